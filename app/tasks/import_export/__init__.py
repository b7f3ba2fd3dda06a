"""Save and read complete definitions of many tasks."""
