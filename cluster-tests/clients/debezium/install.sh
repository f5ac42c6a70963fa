#!/usr/bin/env bash
# Unpacks Debezium Server from Maven Central into ./debezium-server.
set -euo pipefail
version=3.6.0.Final
mvn --batch-mode --quiet -Dmaven.repo.local=repository org.apache.maven.plugins:maven-dependency-plugin:2.8:get \
    -Dtransitive=false "-Dartifact=io.debezium:debezium-server-dist:$version:tar.gz"
rm -rf debezium-server
tar -xzf "repository/io/debezium/debezium-server-dist/$version/debezium-server-dist-$version.tar.gz"
