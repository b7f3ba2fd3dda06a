"""Ask Punctual before the app executes a message."""
