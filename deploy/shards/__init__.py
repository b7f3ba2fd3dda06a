"""`punctual shards`, and the links through which shards read each other."""
