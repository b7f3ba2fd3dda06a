"""One module or package for each command, such as `punctual doctor`."""
