"""The addresses of shards, and the links between their databases."""
