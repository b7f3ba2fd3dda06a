"""Check, limit and deduplicate requests before their views run."""
