"""Schemas of the routes in `web.api.tasks`."""
