apiVersion: v2
name: tristream
description: A self-hosted, replicated Kinesis, with nodes in three zones
version: 0.5.0
kubeVersion: ">=1.27.0-0"
