"""`set` and `unset` of `punctual secrets` and `punctual channels`: change `settings.env`, and reload the server."""
