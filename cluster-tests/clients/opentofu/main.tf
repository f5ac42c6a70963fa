# An encrypted stream with tags and a consumer. The provider has no settings: it reads the endpoint, the region and the
# credentials from the environment.

terraform {
  required_providers {
    aws = { source = "registry.terraform.io/hashicorp/aws" }
  }
}

provider "aws" {}

variable "stream" { type = string }
variable "shards" { type = number }
variable "retention_hours" { type = number }
variable "tags" { type = map(string) }

data "aws_caller_identity" "current" {}

resource "aws_kinesis_stream" "orders" {
  name             = var.stream
  shard_count      = var.shards
  retention_period = var.retention_hours
  encryption_type  = "KMS"
  kms_key_id       = "alias/aws/kinesis"
  tags             = var.tags

  lifecycle {
    postcondition {
      condition     = split(":", self.arn)[4] == data.aws_caller_identity.current.account_id
      error_message = "The stream does not belong to the caller's account."
    }
  }
}

resource "aws_kinesis_stream_consumer" "reader" {
  name       = "reader"
  stream_arn = aws_kinesis_stream.orders.arn
  tags       = var.tags
}
