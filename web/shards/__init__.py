"""How requests use shards: `routes` chooses one, and `bulk` and `imports` visit several."""
