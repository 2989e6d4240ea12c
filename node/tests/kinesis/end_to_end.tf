# The resources of end_to_end.py. The provider's block comes from docs/use/kinesis.md.

terraform {
  required_providers {
    aws = { source = "registry.terraform.io/hashicorp/aws" }
  }
}

variable "size" { type = number }
variable "url" { type = string }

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

# No worker runs here: these check that a description matches what the provider has sent.
locals {
  role   = "arn:aws:iam::000000000000:role/unused"
  bucket = "arn:aws:s3:::lake"
}

resource "aws_kinesis_firehose_delivery_stream" "lake" {
  name        = "lake"
  destination = "extended_s3"
  tags        = { size = var.size }

  server_side_encryption {
    enabled = var.size == 1
  }

  extended_s3_configuration {
    role_arn       = local.role
    bucket_arn     = local.bucket
    prefix         = "size-${var.size}/"
    buffering_size = 64

    processing_configuration {
      enabled = true
      processors {
        type = "Lambda"
        parameters {
          parameter_name  = "LambdaArn"
          parameter_value = "arn:aws:lambda:us-east-1:000000000000:function:clean:$LATEST"
        }
      }
    }

    dynamic "data_format_conversion_configuration" {
      for_each = var.size == 1 ? [1] : []
      content {
        input_format_configuration {
          deserializer {
            hive_json_ser_de {}
          }
        }
        output_format_configuration {
          serializer {
            parquet_ser_de {}
          }
        }
        schema_configuration {
          role_arn      = local.role
          database_name = "shop"
          table_name    = "orders"
        }
      }
    }
  }
}

resource "aws_kinesis_firehose_delivery_stream" "web" {
  name        = "web"
  destination = "http_endpoint"

  kinesis_source_configuration {
    kinesis_stream_arn = aws_kinesis_stream.orders.arn
    role_arn           = local.role
  }

  http_endpoint_configuration {
    url            = var.url
    name           = "orders"
    access_key     = "key-${var.size}"
    role_arn       = local.role
    s3_backup_mode = var.size == 1 ? "FailedDataOnly" : "AllData"

    s3_configuration {
      role_arn   = local.role
      bucket_arn = local.bucket
    }
  }
}

resource "aws_kinesis_firehose_delivery_stream" "table" {
  name        = "table"
  destination = "iceberg"

  iceberg_configuration {
    role_arn           = local.role
    catalog_arn        = "arn:aws:glue:us-east-1:000000000000:catalog"
    buffering_interval = 60 * var.size

    destination_table_configuration {
      database_name = "shop"
      table_name    = "orders"
    }

    s3_configuration {
      role_arn   = local.role
      bucket_arn = local.bucket
    }
  }
}

resource "aws_lambda_event_source_mapping" "orders" {
  event_source_arn        = aws_kinesis_stream.orders.arn
  function_name           = "arn:aws:lambda:us-east-1:000000000000:function:clean"
  starting_position       = "LATEST"
  batch_size              = 10 * var.size
  enabled                 = var.size == 1
  function_response_types = var.size == 1 ? ["ReportBatchItemFailures"] : []
  tags                    = { size = var.size }

  dynamic "filter_criteria" {
    for_each = var.size == 1 ? [1] : []
    content {
      filter {
        pattern = jsonencode({ data = { state = ["paid"] } })
      }
    }
  }
}
