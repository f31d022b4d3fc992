# Turns compose.yaml into a standby cluster, on a machine in another region. Put these lines into the
# file `.env`, with the variables of ../operate/s3.md, and run `docker compose up --build --detach`:
#
#   COMPOSE_FILE=compose.yaml:compose.standby.yaml
#   STANDBY_FROM=s3://backups/prod
#
# Without --planned, promotion does not stop the old primary, so keep clients away from it first. Then run:
#
#   docker compose exec standby quorate standby promote s3://backups/prod
#
# To back up the promoted cluster, add COMPOSE_PROFILES=promoted and a new BACKUP_TO to `.env`, and
# run `docker compose up --detach` again.

x-node: &node
  environment:
    # The cluster id must differ from the primary's.
    QUORATE_CLUSTER_ID: ${STANDBY_CLUSTER_ID:-standby}
    # The nodes wait until the agent creates the cluster.
    QUORATE_BOOTSTRAP: 'false'

services:
  q0: *node
  q1: *node
  q2: *node
  # A standby cannot be backed up before its promotion.
  backup:
    profiles: [promoted]
  standby:
    extends: { file: compose.yaml, service: backup }
    command:
      - standby
      - follow
      - ${STANDBY_FROM:?name the backup location of the primary}
      # A standby cannot split its shards, so allow for the growth of the primary.
      - --shards=${STANDBY_SHARDS:-8}
      - --delay=${STANDBY_DELAY:-0s}
      - --idle-after-promotion
