apiVersion: v2
name: tristream
description: A self-hosted, replicated Kinesis, with one node in each of three zones
version: 0.1.0
kubeVersion: ">=1.27.0-0"
