"""The units and the account of the service."""
