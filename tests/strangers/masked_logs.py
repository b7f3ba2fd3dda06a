"""A project that configures its root logger at import, as Django's LOGGING does."""

import logging

from celery import shared_task


class Masking(logging.Formatter):
    def format(self, record):
        return super().format(record).replace("hunter22", "***")


class MaskingHandler(logging.StreamHandler):
    def format(self, record):
        return super().format(record).replace("swordfish", "***")


handler = logging.StreamHandler()
handler.setLevel("WARNING")
handler.setFormatter(Masking())
handlers = [handler, MaskingHandler()]
for each in handlers:
    each.addFilter(lambda record: "card" not in record.getMessage())

for_errors = logging.StreamHandler()
for_errors.setLevel("ERROR")
for_outages = MaskingHandler()
for_outages.setLevel("CRITICAL")
logging.basicConfig(level="INFO", handlers=[*handlers, for_errors, for_outages], force=True)


def sign_in():
    logging.getLogger("shop").info("password hunter22 swordfish")
    logging.getLogger("shop").info("card 4111")
    logging.getLogger("shop").error("card declined")


plain = shared_task(name="masked.plain")(sign_in)
threaded = shared_task(name="masked.threaded", threaded=True)(sign_in)
