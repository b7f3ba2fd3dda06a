"""The drill's connected app, with the settings that the guide for three machines recommends."""

import os
import socket

from drill.connected_app import app

app.conf.task_default_queue_type = "quorum"
app.conf.broker_read_url = app.conf.broker_write_url = os.environ["BROKER_NODES"]
app.conf.broker_connection_timeout = 1
keepalive = {socket.TCP_KEEPIDLE: 2, socket.TCP_KEEPINTVL: 1, socket.TCP_USER_TIMEOUT: 9000}
app.conf.broker_transport_options = {"confirm_publish": True, "socket_settings": keepalive}
