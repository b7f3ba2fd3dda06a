"""`python -m deploy.restore`."""

import sys

from deploy.server import pipes
from deploy.server.backups.restore import main

if __name__ == "__main__":
    sys.exit(pipes.run(main))
