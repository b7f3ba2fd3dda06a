"""The logins, certificates and ports for joined machines."""
