"""The built-in target `upstream.wait`: the tasks that it names, and their runs that count."""
