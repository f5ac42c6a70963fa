"""Runs boto3 through two load balancers under every fault, and checks what it is told."""
