# podman-compose merges this file with docker-compose.yml by itself. It follows only one level of `extends`, so it would
# otherwise ask a registry for the image.
services:
  az-a:
    build: .
    pull_policy: never
