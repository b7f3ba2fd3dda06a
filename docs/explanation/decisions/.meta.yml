# These pages are for contributors, so the search leaves them out.
search:
  exclude: true
