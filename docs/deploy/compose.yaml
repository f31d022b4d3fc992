# Three nodes on one machine, without TLS. In a clone, after `npm ci`:
#
#   npm pack --pack-destination docs/deploy
#   cd docs/deploy && docker compose up --build --wait
#   docker compose exec q0 quorate cluster status
#
# The nodes advertise the names q0, q1 and q2, which only containers in this network can resolve.
# From the host, use the published ports, where each node forwards requests to the leaders:
#
#   redis-cli -p 6379 set greeting hello      (Redis without cluster mode)
#   quorate get greeting                      (gRPC, port 7400)
#   http://localhost:7402/ui/                 (dashboard)
#
# Redis Sentinel clients are sent to q0:6379 and so on. To use them from the host, give each node its
# published port, for example QUORATE_REDIS_PLAIN_ANNOUNCE: 127.0.0.1:6380 for q1.
#
# Anyone who reaches these ports can read and change everything, so keep them on 127.0.0.1.
name: quorate

x-environment: &environment
  QUORATE_CLUSTER_ID: compose
  QUORATE_SEEDS: q0,q1,q2
  QUORATE_BOOTSTRAP: 'true'
  # The nodes need no TLS, because their ports are published only on 127.0.0.1.
  QUORATE_INSECURE: 'true'
  # After the first start, put the identity that `cluster status` shows into the file `.env`.
  QUORATE_EXPECT_CLUSTER: ${QUORATE_EXPECT_CLUSTER:-}
  QUORATE_REDIS_PLAIN_ADDRESS: '[::]:6379'
  QUORATE_DASHBOARD: full
  # With a mem_limit of at least 4g, these two variables make large values faster.
  # MALLOC_MMAP_THRESHOLD_: '8388608'
  # MALLOC_TRIM_THRESHOLD_: '67108864'

x-node: &node
  image: quorate:0.7.0
  # The image is built here, and no registry has it.
  pull_policy: never
  restart: unless-stopped
  stop_grace_period: 60s
  read_only: true
  cap_drop: [ALL]
  security_opt: ['no-new-privileges:true']
  # The storage engine takes a quarter of this. From 4g, also set the MALLOC variables above.
  mem_limit: 2g
  ulimits:
    nofile: 524288
  logging:
    driver: local

services:
  q0:
    <<: *node
    build: .
    environment:
      <<: *environment
      QUORATE_ADVERTISE_HOST: q0
    volumes: ['q0:/data']
    ports: ['127.0.0.1:6379:6379', '127.0.0.1:7400:7400', '127.0.0.1:7402:7402']
  q1:
    <<: *node
    environment:
      <<: *environment
      QUORATE_ADVERTISE_HOST: q1
    volumes: ['q1:/data']
    ports: ['127.0.0.1:6380:6379', '127.0.0.1:7410:7400', '127.0.0.1:7412:7402']
  q2:
    <<: *node
    environment:
      <<: *environment
      QUORATE_ADVERTISE_HOST: q2
    volumes: ['q2:/data']
    ports: ['127.0.0.1:6381:6379', '127.0.0.1:7420:7400', '127.0.0.1:7422:7402']
  # Hourly backups go into a volume, which `docker compose down --volumes` deletes too. To keep them
  # elsewhere, put BACKUP_TO=s3://BUCKET/PATH and the variables of ../operate/s3.md into the file `.env`.
  # BACKUP_POINT_EVERY=10s adds restore points, which the standby of compose.standby.yaml needs.
  backup:
    <<: *node
    command: >-
      backup run "${BACKUP_TO:-/data}" --every=1h --keep=24 --keep-daily=14
      ${BACKUP_POINT_EVERY:+--point-every=$BACKUP_POINT_EVERY}
    environment:
      QUORATE_ENDPOINTS: q0,q1,q2
      AWS_ACCESS_KEY_ID: ${AWS_ACCESS_KEY_ID:-}
      AWS_SECRET_ACCESS_KEY: ${AWS_SECRET_ACCESS_KEY:-}
      AWS_SESSION_TOKEN: ${AWS_SESSION_TOKEN:-}
      AWS_EC2_METADATA_DISABLED: ${AWS_EC2_METADATA_DISABLED:-}
      AWS_REGION: ${AWS_REGION:-}
      AWS_ENDPOINT_URL: ${AWS_ENDPOINT_URL:-}
      AWS_ENDPOINT_URL_S3: ${AWS_ENDPOINT_URL_S3:-}
      QUORATE_S3_ADDRESSING: ${QUORATE_S3_ADDRESSING:-}
      QUORATE_S3_SSE: ${QUORATE_S3_SSE:-}
      QUORATE_S3_SSE_KMS_KEY_ID: ${QUORATE_S3_SSE_KMS_KEY_ID:-}
      HTTPS_PROXY: ${HTTPS_PROXY:-}
      NO_PROXY: ${NO_PROXY:-}
    # Restore points are merged in /tmp. A tmpfs would count towards the memory limit.
    volumes: ['backup:/data', /tmp]
    # The image's health check is for nodes. `quorate cluster status` reports failing backups.
    healthcheck:
      test: [CMD, 'true']

volumes:
  q0:
  q1:
  q2:
  backup:
