provider "azurerm" {
  features {}
  # The storage account has no keys.
  storage_use_azuread = true
}

module "alluvium" {
  source          = "../../modules/azure"
  name            = "events"
  region          = var.region
  node_count      = var.node_count
  package_url     = var.package_url
  package_sha256  = var.package_sha256
  ssh_public_key  = var.ssh_public_key
  certificates    = var.certificates
  trusted_network = var.certificates == ""

  admin_cidrs          = var.admin_cidrs
  client_cidrs         = var.client_cidrs
  machine_type         = var.machine_type
  package_architecture = var.package_architecture
  volume_gb            = var.volume_gb
  rolling_change       = var.rolling_change
  bucket               = var.bucket
  tiered_storage       = var.tiered_storage
  backup_schedule      = var.backup_schedule
  connect_allow        = var.connect_allow
  kafka                = var.kafka
  extra_config         = var.extra_config
}
