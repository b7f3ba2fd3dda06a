"""The commands. `punctual.cli.__main__` imports only the one that is called."""
