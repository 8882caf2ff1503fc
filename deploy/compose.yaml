# memcached and three workers, one of which is the leader. From the project root:
#     docker compose --file deploy/compose.yaml up --build
# The log shows which worker is the leader. Kill it (e.g. `docker kill politics-mailer-1`) to see a failover.
name: politics

services:
  leases:
    image: memcached:1.6
    command: [memcached, -M, -m, "64"]
    restart: unless-stopped

  mailer:
    build:
      context: ..
      dockerfile: deploy/Containerfile
    depends_on: [leases]
    environment:
      POLITICS_STORE: memcached://leases:11211
    deploy:
      replicas: 3
    restart: unless-stopped
    # Must exceed the worker's `grace` (default 10 seconds).
    stop_grace_period: 20s

# A bridge network forwards multicast, so workers discover each other over mDNS. Elections also work without it.
networks:
  default:
    driver: bridge
