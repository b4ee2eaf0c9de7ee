# One cluster across two clouds: three nodes on AWS create it and two on Azure join. You must link
# the two networks yourself, with a VPN or a dedicated line; the output `network_links` identifies
# them. Nodes have `cloud=`, `region=` and `zone=` localities, so the replicas of a partition are
# spread over both clouds.
provider "aws" {
  region = var.aws_region
}

provider "azurerm" {
  features {}
}

locals {
  aws_cidr   = "10.42.0.0/16"
  azure_cidr = "10.43.0.0/16"
}

module "aws" {
  source          = "../../modules/aws"
  name            = "events-aws"
  region          = var.aws_region
  cidr            = local.aws_cidr
  peer_cidrs      = [local.azure_cidr]
  node_count      = 3
  image_id        = var.image_id
  ssh_public_key  = var.ssh_public_key
  package_url     = var.package_url
  package_sha256  = var.package_sha256
  admin_cidrs     = var.admin_cidrs
  rolling_change  = var.rolling_change
  extra_config    = var.extra_config
  trusted_network = true
}

module "azure" {
  source          = "../../modules/azure"
  name            = "events-azure"
  region          = var.azure_region
  cidr            = local.azure_cidr
  peer_cidrs      = [local.aws_cidr]
  join            = module.aws.join
  node_count      = 2
  zones           = ["1", "2"]
  package_url     = var.package_url
  package_sha256  = var.package_sha256
  ssh_public_key  = var.ssh_public_key
  admin_cidrs     = var.admin_cidrs
  rolling_change  = var.rolling_change
  extra_config    = var.extra_config
  trusted_network = true
}
