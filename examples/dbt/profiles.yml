galoo:
  target: local
  outputs:
    local:
      type: postgres
      host: "{{ env_var('GALOO_PG_HOST', '127.0.0.1') }}"
      port: "{{ env_var('GALOO_PG_PORT', '5433') | as_number }}"
      user: "{{ env_var('GALOO_USER', 'galoo') }}"
      password: "{{ env_var('DBT_ENV_SECRET_GALOO_PASSWORD', '') }}"
      # A database is a game.
      dbname: "{{ env_var('GALOO_GAME', 'arena') }}"
      schema: analytics
      threads: 4
