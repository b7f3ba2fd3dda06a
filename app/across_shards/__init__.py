"""Work across shards that needs the rules of tasks, limits and calendars. `app.shards` lies below these rules."""
