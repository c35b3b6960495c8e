# examples/counter as a fleet of any size on one host. docs/operations/deployment.md has the commands.
name: counter
services:
  counter:
    build: .
    scale: 3 # without this, 'up' removes all containers but one
    command:
      - --seeds=counter:7400 # Docker resolves the service's name to all its containers
      - --auto-recover
      - --shutdown-timeout=60s
      - --data=/data
      - --store=/store
      - --insecure-listen-beyond-loopback # only this host and these containers reach the network
    ports: ["127.0.0.1::8001"]
    volumes:
      - /data # one volume per container, which a re-created container keeps
      - store:/store
    restart: unless-stopped
    stop_grace_period: 65s # more than --shutdown-timeout; the default is 10s
volumes:
  store:
