version: 2

sources:
  - name: game
    schema: public
    tables:
      - name: events
