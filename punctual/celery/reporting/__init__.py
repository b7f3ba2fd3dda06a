"""Report the app's runs and workers to Punctual."""
