locals {
  # Host keys are recorded under the machine's id, because a replacement keeps the address.
  host_key  = "-o StrictHostKeyChecking=accept-new"
  jump_host = length(var.admin_cidrs) == 0 ? "" : "admin0@${azurerm_public_ip.jump[0].ip_address}"
  proxy = [for id in azurerm_linux_virtual_machine.jump[*].virtual_machine_id :
    "-o ProxyCommand='ssh ${local.host_key} -o HostKeyAlias=${id} -W %h:%p ${local.jump_host}'"
  ]
  balancer_name = cidrhost(local.node_cidr, 15)
}

output "jump_host" {
  description = "USER@ADDRESS of the jump host, for `ssh -J`. Empty without `admin_cidrs`."
  value       = local.jump_host
}

output "backup_url" {
  description = "Location of the backups, which only the first node may use. Empty without `bucket`."
  value       = var.bucket == "" ? "" : local.backup_url
}

output "nodes" {
  description = "Name, zone, private address and id of every node."
  value = [for index, node in local.nodes : {
    name       = node.name
    zone       = azurerm_linux_virtual_machine.node[index].zone
    private_ip = node.address
    id         = azurerm_linux_virtual_machine.node[index].id
  }]
}

output "client_endpoint" {
  description = "Address of the load balancer, which routes the client ports to the nodes that are ready."
  value       = azurerm_lb.clients.frontend_ip_configuration[0].private_ip_address
}

output "join" {
  description = "Seed addresses, for the `join` input of another site."
  value       = local.seeds
}

output "cidr" {
  description = "Address range of this site, for the `peer_cidrs` input of another site."
  value       = var.cidr
}

output "network" {
  description = "Id and resource group of the network, for linking sites."
  value       = { id = azurerm_virtual_network.this.id, resource_group = azurerm_resource_group.this.name }
}

output "ansible_inventory" {
  description = "Inventory for the playbooks, as YAML."
  value = yamlencode({
    node = {
      hosts = { for index, node in local.nodes :
        node.name => merge(module.user_data[index].inventory_host, {
          ansible_user            = "admin0"
          ansible_ssh_common_args = join(" ", concat([local.host_key, "-o HostKeyAlias=${azurerm_linux_virtual_machine.node[index].virtual_machine_id}"], local.proxy))
          node_certs_hosts        = [local.balancer_name]
        })
      }
    }
  })
}
