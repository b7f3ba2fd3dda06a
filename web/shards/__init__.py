"""How requests use shards: `web.access.routes` chooses one, and these modules visit several."""
