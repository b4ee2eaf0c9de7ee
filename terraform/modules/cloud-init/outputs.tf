output "user_data" {
  description = "Text to give to a machine at its first boot."
  value       = local.user_data
}

# Without them a playbook would give the node another configuration, with another data directory.
output "inventory_host" {
  description = "Variables of the machine for the Ansible role, which keeps to them what the node was told here."
  value = {
    ansible_host      = var.address
    node_data_dir     = local.config.data_dir
    node_locality     = local.config.locality
    node_seeds        = var.seeds
    node_extra_config = var.extra_config
    node_insecure     = var.trusted_network
    node_certs_dir    = lookup(local.secured, "certs_dir", "")

    node_admin_password_file = lookup(local.secured, "admin_password_file", "")
  }
}
