"""When a task runs: its chain and its coming slots."""
