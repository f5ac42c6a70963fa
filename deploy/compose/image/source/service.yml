# Without TRISTREAM_IMAGE, every `up` builds the checkout, which takes seconds if nothing has changed.
services:
  image:
    build: ../../../..
    pull_policy: build
