locals {
  # Host keys are recorded under the machine's id, because a replacement keeps the address.
  host_key  = "-o StrictHostKeyChecking=accept-new"
  jump_host = length(var.admin_cidrs) == 0 ? "" : "admin@${aws_eip.jump[0].public_ip}"
  proxy = [for id in aws_instance.jump[*].id :
    "-o ProxyCommand='ssh ${local.host_key} -o HostKeyAlias=${id} -W %h:%p ${local.jump_host}'"
  ]
  balancer_name = "*.elb.${var.region}.amazonaws.com"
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
    zone       = local.zones[node.zone]
    private_ip = node.address
    id         = aws_instance.node[index].id
  }]
}

output "client_endpoint" {
  description = "Address of the load balancer, which routes the client ports to the nodes that are ready."
  value       = aws_lb.clients.dns_name
}

output "join" {
  description = "Seed addresses, for the `join` input of another site."
  value       = local.seeds
}

output "cidr" {
  description = "Address range of this site, for the `peer_cidrs` input of another site."
  value       = aws_vpc.this.cidr_block
}

output "network" {
  description = "Ids of the network and of its nodes' route table, for linking sites."
  value       = { id = aws_vpc.this.id, route_table_id = aws_route_table.nodes.id }
}

output "ansible_inventory" {
  description = "Inventory for the playbooks, as YAML."
  value = yamlencode({
    node = {
      hosts = { for index, node in local.nodes :
        node.name => merge(module.user_data[index].inventory_host, {
          ansible_user            = "admin"
          ansible_ssh_common_args = join(" ", concat([local.host_key, "-o HostKeyAlias=${aws_instance.node[index].id}"], local.proxy))
          node_certs_hosts        = [local.balancer_name]
        })
      }
    }
  })
}
