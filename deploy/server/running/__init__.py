"""A running server or joined machine."""
