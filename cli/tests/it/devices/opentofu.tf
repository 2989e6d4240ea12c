terraform {
  required_providers {
    aws = { source = "registry.terraform.io/hashicorp/aws" }
  }
}

variable "step" { type = number }

data "aws_iot_endpoint" "gateway" { endpoint_type = "iot:Data-ATS" }

resource "aws_iot_thing" "pump" {
  name       = "pump"
  attributes = { "step${var.step}" = "yes" }
}

resource "aws_iot_certificate" "pump" { active = true }

resource "aws_iot_certificate" "spare" {
  csr    = file("spare.csr")
  active = var.step == 2
}

resource "aws_iot_policy" "farm" {
  name = "farm"
  policy = jsonencode({
    Version   = "2012-10-17"
    Statement = [{ Sid = "Step${var.step}", Effect = "Allow", Action = ["iot:Connect", "iot:Publish"], Resource = "*" }]
  })
}

resource "aws_iot_policy_attachment" "pump" {
  policy = aws_iot_policy.farm.name
  target = aws_iot_certificate.pump.arn
}

resource "aws_iot_thing_principal_attachment" "pump" {
  thing     = aws_iot_thing.pump.name
  principal = aws_iot_certificate.pump.arn
}

resource "aws_iot_topic_rule" "farm" {
  name        = "farm"
  description = "All readings"
  enabled     = var.step == 2
  sql         = "SELECT ${var.step} AS step FROM 'farm/#'"
  sql_version = "2016-03-23"

  kinesis {
    stream_name   = "farm"
    partition_key = "$${topic()}"
    role_arn      = "arn:aws:iam::000000000000:role/iot"
  }

  error_action {
    republish {
      topic    = "errors"
      qos      = 1
      role_arn = "arn:aws:iam::000000000000:role/iot"
    }
  }
}

output "files" {
  value     = { "pump.pem" = aws_iot_certificate.pump.certificate_pem, "pump.key" = aws_iot_certificate.pump.private_key }
  sensitive = true
}
