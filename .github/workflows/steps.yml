# actionlint has checked this workflow, but it has not run on GitHub yet.
name: Steps

on:
  workflow_call:
    inputs:
      list:
        description: The argument of .ci/run
        type: string
        required: true
      builds:
        description: With `save`, the job builds instead of running steps. With `use`, it begins with those builds.
        type: string
        default: ''
      needs-kubelets:
        description: Whether a step fails if the runner cannot run kubelets
        type: boolean
        default: false

permissions:
  contents: read

jobs:
  run:
    # Kubelets need cgroup v1, which GitHub's own runners lack.
    runs-on: ${{ inputs.list == 'all/kubernetes' && vars.KUBERNETES_RUNNER || 'ubuntu-24.04' }}
    timeout-minutes: 180
    env:
      COMMAND: ${{ inputs.builds == 'save' && '.ci/cache build' || format('.ci/run {0}', inputs.list) }}
      NEEDS_KUBELETS: ${{ inputs.needs-kubelets }}
    steps:
      - name: Free disk space
        if: runner.environment == 'github-hosted'
        run: |
          sudo rm -rf /usr/local/lib/android /usr/local/.ghcup /usr/share/dotnet /usr/share/swift /opt/hostedtoolcache/CodeQL
          docker image prune --all --force
      - uses: actions/checkout@v7
        with:
          # The checks of upgrades begin with an earlier release.
          fetch-depth: 0
          persist-credentials: false
      - uses: actions/download-artifact@v8
        if: inputs.builds == 'use'
        with:
          name: builds
          path: ${{ runner.temp }}/builds
      - uses: mamba-org/setup-micromamba@v3
      # conda-forge has no Maven 3.10, so the runner's Maven downloads it.
      - name: Install Maven
        working-directory: ${{ runner.temp }}
        run: |
          mvn --batch-mode --quiet dependency:unpack -Dartifact=org.apache.maven:apache-maven:3.10.3:tar.gz:bin -DoutputDirectory="$PWD"
          mv apache-maven-* maven
      # The steps install Debian's packages as root and start their own Docker engine. The binary must also be linked
      # against the C library of the image.
      - name: Run .ci/run on Debian
        run: |
          docker run --rm --init --privileged --env CI=true --env COMMAND --env NEEDS_KUBELETS \
            --volume /var/lib/docker --volume "$RUNNER_TEMP/builds:/builds" \
            --volume "$PWD:/checkout:ro" --volume "$PWD/logs:/logs" --volume "$RUNNER_TEMP/maven:/opt/maven:ro" \
            --volume "$(command -v micromamba):/usr/local/bin/micromamba:ro" rust:1.100-bookworm bash -ec '
              apt-get update
              apt-get install -y --no-install-recommends iproute2 procps
              micromamba create --yes --prefix /opt/tools --channel conda-forge go-nocgo=1.27 nodejs=26 openjdk=25 python=3.15
              # The image has an older Python, which comes before /opt/tools on the path.
              ln -s /opt/tools/bin/python3 /opt/maven/bin/mvn /usr/local/bin
              rustup component add clippy rustfmt
              # With cgroup v2, the inner engine needs a root cgroup without processes.
              if [ -e /sys/fs/cgroup/cgroup.controllers ]; then
                mkdir /sys/fs/cgroup/run
                for pid in 1 $$; do echo "$pid" >/sys/fs/cgroup/run/cgroup.procs; done
              fi
              cp -R /checkout /src
              cd /src
              mkdir -p ~/.cache
              [ ! -e /builds/builds.tar ] || tar -C ~/.cache -xf /builds/builds.tar
              trap "cp target/ci/*.log /logs || true" EXIT
              PATH=$PATH:/opt/tools/bin $COMMAND
              # An artifact would lose the modes and times of the files.
              [ "$COMMAND" != ".ci/cache build" ] || tar -C ~/.cache --format=posix -cf /builds/builds.tar tristream-ci'
      - uses: actions/upload-artifact@v7
        if: inputs.builds == 'save'
        with:
          name: builds
          path: ${{ runner.temp }}/builds
          retention-days: 1
      - uses: actions/upload-artifact@v7
        if: failure()
        with:
          name: logs-${{ job.check_run_id }}
          path: logs
