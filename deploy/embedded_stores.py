"""`python -m deploy.embedded_stores`."""

import sys

from deploy.server.stores.embedded_stores import main

if __name__ == "__main__":
    sys.exit(main())
