"""Finds the known reasons why the next run of a task cannot succeed. `app.queries.obstacles` reads the results."""
