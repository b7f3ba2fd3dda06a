"""The tasks that Punctual creates for itself."""
