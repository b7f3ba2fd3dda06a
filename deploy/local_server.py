"""`python -m deploy.local_server`."""

import sys

from deploy.server.commands.local_server import main

if __name__ == "__main__":
    sys.exit(main())
