# A secure three-node cluster on one machine. See docs/operating/deployment.md.
name: galoo

x-galoo: &galoo
  image: galoo:0.5.0
  pull_policy: never
  read_only: true
  tmpfs: [/tmp]
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]

x-node: &node
  <<: *galoo
  command: [server, --join, "galoo-1:7400,galoo-2:7400,galoo-3:7400"]
  depends_on:
    certs: {condition: service_completed_successfully}
  restart: unless-stopped
  stop_grace_period: 2m
  ulimits:
    nofile: 524288

x-operator: &operator
  <<: *galoo
  environment:
    GALOO_ADDR: galoo-1:7400,galoo-2:7400,galoo-3:7400
    GALOO_CERTS_DIR: /etc/galoo/operator
  volumes: ["operator:/etc/galoo/operator:ro"]
  healthcheck: {disable: true}

services:
  # Creates the certificates at the first start. The nodes cannot read the keys of the CA and the operator.
  certs:
    <<: *operator
    entrypoint: [sh, -ec]
    command:
      - |
        test -f /etc/galoo/operator/operator.key || galoo cert init
        test -f /etc/galoo/certs/node.key || galoo cert node --hosts galoo-1,galoo-2,galoo-3 --out /etc/galoo/certs
    volumes: ["operator:/etc/galoo/operator", "certs:/etc/galoo/certs"]

  galoo-1:
    <<: *node
    volumes: ["data-1:/var/lib/galoo", "certs:/etc/galoo/certs:ro"]
    ports: ["127.0.0.1:7400:7400", "127.0.0.1:5433:5433", "127.0.0.1:7480:7480"]
  galoo-2:
    <<: *node
    volumes: ["data-2:/var/lib/galoo", "certs:/etc/galoo/certs:ro"]
  galoo-3:
    <<: *node
    volumes: ["data-3:/var/lib/galoo", "certs:/etc/galoo/certs:ro"]

  # Fails until all nodes listen, and does nothing to a cluster that is already initialized.
  init:
    <<: *operator
    command: [cluster, init]
    depends_on: [galoo-1, galoo-2, galoo-3]
    restart: on-failure

  # Runs a command as the operator: docker compose run --rm cli status
  cli:
    <<: *operator
    command: [status]
    profiles: [tools]

volumes:
  operator:
  certs:
  data-1:
  data-2:
  data-3:
