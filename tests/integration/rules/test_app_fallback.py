"""The ordinary case of `punctual_fallback`. `test_app_outage_table.py` has the others."""

from support.system.app_beat import Follower, Shop


def test_an_app_sends_its_calls_during_an_outage_and_punctual_continues_after_them(system, monkeypatch, tmp_path):
    shop = Shop(system, monkeypatch, tmp_path)
    shop.add("often", 30)
    Follower(shop, punctual_fallback=True)
    shop.run_to(10)
    shop.stop("web", "beats", "workers")
    shop.run_to(105)
    shop.start("web", "beats", "workers")
    shop.run_to(120)
    shop.close()

    assert [(call.at, call.sender) for call in shop.calls] == [(60, "app"), (90, "app"), (120, "punctual")]
