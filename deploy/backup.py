"""`python -m deploy.backup`."""

import sys

from deploy.server import pipes
from deploy.server.backups.backup import main

if __name__ == "__main__":
    sys.exit(pipes.run(main))
