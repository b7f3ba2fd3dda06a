"""The name that `app.monitoring.offers` had in 0.6.0."""

import sys

from app.monitoring import offers

sys.modules[__name__] = offers
