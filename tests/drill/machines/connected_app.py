"""The drill's connected app, with the settings that the guide for three machines recommends."""

from drill.connected_app import app

app.conf.task_default_queue_type = "quorum"
app.conf.broker_heartbeat = 2
app.conf.broker_connection_timeout = 1
app.conf.broker_transport_options = {"confirm_publish": True, "read_timeout": 3, "write_timeout": 3}
