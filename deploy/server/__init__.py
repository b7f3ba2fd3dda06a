"""The local server, and the commands of an operator."""
