# A delivery and a mapping. The provider reads the endpoint, the region and the credentials from the environment.

terraform {
  required_providers {
    aws = { source = "registry.terraform.io/hashicorp/aws" }
  }
}

provider "aws" {}

variable "stage" { type = number }

locals {
  role = "arn:aws:iam::000000000000:role/delivery"
  tags = { "stage${var.stage}" = "test" }
}

resource "aws_kinesis_stream" "source" {
  name        = "tofu"
  shard_count = 1
}

resource "aws_kinesis_firehose_delivery_stream" "archive" {
  name        = "tofu"
  destination = "extended_s3"
  tags        = local.tags

  kinesis_source_configuration {
    kinesis_stream_arn = aws_kinesis_stream.source.arn
    role_arn           = local.role
  }

  extended_s3_configuration {
    role_arn           = local.role
    bucket_arn         = "arn:aws:s3:::tofu"
    prefix             = "stage${var.stage}/"
    buffering_interval = var.stage - 1
    compression_format = var.stage == 1 ? "UNCOMPRESSED" : "GZIP"

    processing_configuration {
      enabled = true
      processors { type = "AppendDelimiterToRecord" }
    }
  }
}

resource "aws_lambda_event_source_mapping" "handler" {
  event_source_arn       = aws_kinesis_stream.source.arn
  function_name          = "handle"
  starting_position      = "TRIM_HORIZON"
  batch_size             = 10 * var.stage
  maximum_retry_attempts = var.stage
  tags                   = local.tags

  destination_config {
    on_failure { destination_arn = "arn:aws:s3:::tofu-failures" }
  }
}
