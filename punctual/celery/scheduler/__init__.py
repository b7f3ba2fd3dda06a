"""`celery beat -S punctual.celery:Scheduler`: the app keeps its schedule, and Punctual keeps the time.

A reader (`readers`) finds the changed entries of the app's own scheduler, `items` converts them, and the process with
the `lease` sends them to Punctual (`copier`). `way_back` returns the tasks to the app's own scheduler.
`identity` keeps several schedules of one app apart.
`handover` reports the calls that the app has sent during an outage, and starts the `fallback`.
"""
