# The services of docker-compose.yml extend these, which hold the workarounds for Docker, Compose and Windows.

# For `sh -c`: runs a script of the checkout, even one with the line endings of Windows.
x-script: &script 'eval "$$(tr -d "\r" <"$$0")"'

services:
  node: &node
    volumes:
      - tls:/var/lib/tristream-tls
      # Docker fills a new volume from the image, and fails if two containers create the same subdirectory at once. So this
      # volume takes only its owner and mode, from an empty directory.
      - secrets:/var/lib/tristream-empty
      - { type: volume, source: secrets, target: /var/lib/tristream-secrets, volume: { nocopy: true } }
      - worker-key:/var/lib/tristream-secrets/worker
      - archive:/var/lib/tristream-archive
  node-that-gets-the-image:
    <<: *node
    # This path is image/service.yml with TRISTREAM_IMAGE, and otherwise image/source/service.yml. The outer variable hides
    # `:+` from docker-compose 1.29, which always gets the second file and builds only a missing image.
    extends:
      file: "image/source/_${NEVER_SET:-${TRISTREAM_IMAGE:+/../}}/../service.yml"
      service: image

  # These start as root, and `as-service` switches to the user of the nodes.
  haproxy:
    user: root
    entrypoint: [sh, -c, *script, /etc/tristream/as-service, haproxy, -db, -f, /etc/tristream/haproxy.cfg]
  worker:
    user: root
    entrypoint: [sh, -c, *script, /etc/tristream/as-service, tristream]
    # A worker has no port, and exits if it cannot start. It is healthy if it keeps running and can reach a node.
    healthcheck:
      test: [CMD-SHELL, "for az in a b c; do curl -fs -m 3 --noproxy '*' az-$$az:4567/healthz && exit; done; exit 1"]
      timeout: 10s

  # This starts as root, and keeps only the capability that it needs to read the private files of a backup.
  restore:
    <<: *node
    user: root
    entrypoint: [setpriv, --reuid, tristream, --regid, tristream, --clear-groups, --no-new-privs,
      --bounding-set, "-all,+dac_override", --inh-caps, "-all,+dac_override", --ambient-caps, +dac_override,
      tristream, restore]

  # These start as root, and `as-owner` switches to the user who owns the checkout on the host.
  chaos:
    user: root
    entrypoint: [sh, -c, *script, /checkout/deploy/as-owner, tristream, chaos]
  shell:
    user: root
    entrypoint: [sh, -c, *script, /checkout/deploy/as-owner]
  lab:
    entrypoint: [sh, -c, *script, /checkout/deploy/as-owner, tristream-lab]
