# With TRISTREAM_IMAGE, docker-compose.yml downloads that image if it is missing, and builds nothing.
services:
  image:
    pull_policy: missing
