"""Send calls through the app's own code, on Punctual's request."""
