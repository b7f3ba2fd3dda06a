"""The requests with which an app copies its entries."""

API = "/api/v1"
SOURCE = "/sources/shop-beat"
OWNED = ["owner:shop-beat"]
HOURLY = {"type": "interval", "every": 3600}


def entry(key, schedule=HOURLY, *, name=None, target="debug.echo", **fields):
    """Return an entry. Without a schedule, it is disabled."""
    task = schedule and {"schedule": schedule, "overlap": "allow"} | fields
    return {"key": key, "name": name or key, "target": target, "task": task, "digest": "d"}


def sync(client, *entries, **fields):
    client.post(f"{API}{SOURCE}/lease", json={"process": "beat"})
    body = {"process": "beat", "version": None, "entries": entries} | fields
    response = client.post(f"{API}{SOURCE}/sync", json=body)
    assert response.status_code == 200, response.text
    return response.json
