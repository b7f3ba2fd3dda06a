"""Shards: several databases, each with a share of the buckets, and with its own beats and workers.

Firing, claims and records know nothing of them. The few rules that span shards use the names below. One database
is one shard, so these find no other one to ask. See docs/explanation/decisions/shards.md.
"""

from app.db.shards import FIRST as FIRST
from app.db.shards import count as count
from app.db.shards import current as current
from app.db.shards import on as on
from app.shards.followers import note_followed as note_followed
from app.shards.layout import new_task_id as new_task_id
from app.shards.layout import of_task as of_task
from app.shards.names import find_taken as find_taken
from app.shards.sessions import ask_by_task as ask_by_task
from app.shards.sessions import ask_each as ask_each
from app.shards.sessions import beside as beside
from app.shards.sessions import coordinator as coordinator
from app.shards.sessions import everywhere as everywhere
from app.shards.sessions import others as others
from app.shards.sessions import reads_everywhere as reads_everywhere
from app.shards.targets import find_targets as find_targets
