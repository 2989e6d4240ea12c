# The resources of end_to_end.py. The provider's block comes from docs/kinesis.md.

terraform {
  required_providers {
    aws = { source = "registry.terraform.io/hashicorp/aws" }
  }
}

variable "size" { type = number }

resource "aws_kinesis_stream" "orders" {
  name             = "orders"
  shard_count      = 2
  retention_period = 24 * var.size
  tags             = { size = var.size }

  # KCL registers a consumer.
  enforce_consumer_deletion = true
}

resource "aws_dynamodb_table" "locks" {
  name           = "locks"
  hash_key       = "lock"
  read_capacity  = 5 * var.size
  write_capacity = 2
  tags           = { size = var.size }

  attribute {
    name = "lock"
    type = "S"
  }

  attribute {
    name = "owner"
    type = "S"
  }

  global_secondary_index {
    name            = "by-owner"
    hash_key        = "owner"
    projection_type = "KEYS_ONLY"
    read_capacity   = var.size
    write_capacity  = 1
  }

  ttl {
    enabled        = true
    attribute_name = "expires"
  }
}
