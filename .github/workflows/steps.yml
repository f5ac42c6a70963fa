# actionlint has checked this workflow, but it has not run on GitHub yet.
name: Steps

on:
  workflow_call:
    inputs:
      list:
        description: The argument of .ci/run
        type: string
        required: true

permissions:
  contents: read

jobs:
  run:
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    env:
      LIST: ${{ inputs.list }}
    steps:
      - name: Free disk space
        run: |
          sudo rm -rf /usr/local/lib/android /usr/local/.ghcup /usr/share/dotnet /usr/share/swift /opt/hostedtoolcache/CodeQL
          docker image prune --all --force
      - uses: actions/checkout@v7
        with:
          # The checks of upgrades begin with an earlier release.
          fetch-depth: 0
          persist-credentials: false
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
          docker run --rm --init --privileged --env CI=true --env LIST --volume /var/lib/docker \
            --volume "$PWD:/checkout:ro" --volume "$PWD/logs:/logs" --volume "$RUNNER_TEMP/maven:/opt/maven:ro" \
            --volume "$(command -v micromamba):/usr/local/bin/micromamba:ro" rust:1.100-bookworm bash -ec '
              apt-get update
              apt-get install -y --no-install-recommends iproute2 procps
              micromamba create --yes --prefix /opt/tools --channel conda-forge go-nocgo=1.27 nodejs=26 openjdk=25 python=3.15
              # The image has an older Python, which comes before /opt/tools on the path.
              ln -s /opt/tools/bin/python3 /opt/maven/bin/mvn /usr/local/bin
              rustup component add clippy rustfmt
              # The inner engine needs a root cgroup without processes.
              mkdir /sys/fs/cgroup/run
              for pid in 1 $$; do echo "$pid" >/sys/fs/cgroup/run/cgroup.procs; done
              cp -R /checkout /src
              cd /src
              trap "cp target/ci/*.log /logs" EXIT
              PATH=$PATH:/opt/tools/bin .ci/run "$LIST"'
      - uses: actions/upload-artifact@v7
        if: failure()
        with:
          name: logs-${{ job.check_run_id }}
          path: logs
