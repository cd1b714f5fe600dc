name: arena
version: "1.0.0"
profile: galoo

flags:
  send_anonymous_usage_stats: false

models:
  arena:
    +persist_docs:
      relation: true
      columns: true
    staging:
      +schema: staging
