"""The ways to send a notification: by a channel, by e-mail and by webhook."""
