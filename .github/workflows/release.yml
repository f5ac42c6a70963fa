# A tag such as v1.2.3 publishes the packages as a release, and the image as ghcr.io/OWNER/REPOSITORY:1.2.3.
# actionlint has checked this workflow, but it has not run on GitHub yet.
name: Release

on:
  push:
    tags: ["v[0-9]*"]

permissions:
  contents: read

defaults:
  run:
    shell: bash

jobs:
  test:
    uses: ./.github/workflows/all.yml
    with:
      needs-kubelets: true

  build:
    strategy:
      matrix:
        include:
          - { arch: amd64, runner: ubuntu-24.04 }
          - { arch: arm64, runner: ubuntu-24.04-arm }
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 120
    env:
      ARCH: ${{ matrix.arch }}
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - name: Check that the tag names the version
        run: grep -Fx "version = \"${GITHUB_REF_NAME#v}\"" Cargo.toml
      - name: Build and test the image
        run: |
          docker build --build-arg PROFILE=dist --build-arg "TRISTREAM_COMMIT=${GITHUB_SHA::7}" --tag "tristream:$ARCH" .
          .ci/one-container --docker "tristream:$ARCH"
          mkdir out
          docker save --output "out/image-$ARCH.tar" "tristream:$ARCH"
      - name: Package and test the same binary
        run: |
          docker cp "$(docker create "tristream:$ARCH"):/usr/local/bin/tristream" tristream
          docker run --rm --init --volume "$PWD:/src" --workdir /src rust:1.100-bookworm \
            cargo x dist --program tristream --check
          cp target/dist/*.deb target/dist/*.tar.gz out
      - uses: actions/upload-artifact@v7
        with:
          name: release-${{ matrix.arch }}
          path: out

  publish:
    needs: [test, build]
    runs-on: ubuntu-24.04
    permissions:
      contents: write
      packages: write
    env:
      GH_TOKEN: ${{ github.token }}
    steps:
      - uses: actions/download-artifact@v8
        with:
          pattern: release-*
          merge-multiple: true
      - name: Publish the image
        run: |
          image="ghcr.io/${GITHUB_REPOSITORY,,}:${GITHUB_REF_NAME#v}"
          docker login ghcr.io --username "$GITHUB_ACTOR" --password-stdin <<<"$GH_TOKEN"
          for arch in amd64 arm64; do
            docker load --input "image-$arch.tar"
            docker tag "tristream:$arch" "$image-$arch"
            docker push "$image-$arch"
          done
          docker buildx imagetools create --tag "$image" "$image-amd64" "$image-arm64"
      - name: Publish the packages
        run: |
          sha256sum ./*.deb ./*.tar.gz >SHA256SUMS
          gh release create "$GITHUB_REF_NAME" --repo "$GITHUB_REPOSITORY" --verify-tag --generate-notes \
            ./*.deb ./*.tar.gz SHA256SUMS
