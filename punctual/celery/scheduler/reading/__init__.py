"""Read the entries of the app's scheduler."""
