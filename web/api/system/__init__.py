"""The routes about the whole system."""
