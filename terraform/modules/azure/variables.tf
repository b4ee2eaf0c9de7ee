variable "name" {
  description = "Name of the cluster, and the prefix of all resource and machine names."
  type        = string
  validation {
    condition     = can(regex("^[a-z][a-z0-9-]{1,22}$", var.name))
    error_message = "Use 2 to 23 lower-case letters, digits and dashes."
  }
}

variable "region" {
  description = "Region of the machines, such as westeurope."
  type        = string
}

variable "zones" {
  description = "Availability zones to spread the nodes over, as numbers such as 1."
  type        = list(string)
  default     = ["1", "2", "3"]
  validation {
    condition     = 0 < length(var.zones) && length(setsubtract(var.zones, ["1", "2", "3"])) == 0 && length(distinct(var.zones)) == length(var.zones)
    error_message = "Specify one to three distinct zones out of 1, 2 and 3."
  }
}

variable "node_count" {
  description = "Number of nodes. Three nodes in three zones tolerate the loss of one."
  type        = number
  default     = 3
  validation {
    condition     = 1 <= var.node_count && var.node_count <= 200 && floor(var.node_count) == var.node_count
    error_message = "The node count must be an integer from 1 to 200."
  }
}

variable "machine_type" {
  description = "Instance type of the machines."
  type        = string
  default     = "Standard_D4s_v5"
}

variable "image_id" {
  description = "Machine image. Defaults to the newest Debian 12 for the instance type's architecture."
  type        = string
  default     = ""
}

variable "volume_gb" {
  description = "Size of each data volume, in GB."
  type        = number
  default     = 100
  validation {
    condition     = 1 <= var.volume_gb && var.volume_gb <= 32767
    error_message = "The volume size must be from 1 to 32767 GB."
  }
}

variable "cidr" {
  description = "Address range of the network: a /16 that no other site uses."
  type        = string
  default     = "10.43.0.0/16"
  validation {
    condition     = can(cidrhost(var.cidr, 0)) && endswith(var.cidr, "/16")
    error_message = "Specify a /16 network, such as 10.43.0.0/16."
  }
}

variable "client_cidrs" {
  description = "Additional networks that clients may connect from."
  type        = list(string)
  default     = []
  validation {
    condition     = alltrue([for cidr in var.client_cidrs : can(cidrhost(cidr, 0)) && cidr != "0.0.0.0/0"])
    error_message = "Specify networks such as 10.0.0.0/16. 0.0.0.0/0 is rejected because nodes may run without authentication."
  }
}

variable "peer_cidrs" {
  description = "Networks of the other sites of the same cluster."
  type        = list(string)
  default     = []
  validation {
    condition     = alltrue([for cidr in var.peer_cidrs : can(cidrhost(cidr, 0)) && cidr != "0.0.0.0/0"])
    error_message = "Specify networks such as 10.42.0.0/16, not 0.0.0.0/0."
  }
}

variable "join" {
  description = "The `join` output of the site that created the cluster. Leave it empty for that site."
  type        = list(string)
  default     = []
}

variable "certificates" {
  description = "Id of the key vault that holds the certificates, in one secret named after each node."
  type        = string
  default     = ""
  validation {
    condition     = var.certificates == "" || can(regex("/providers/Microsoft.KeyVault/vaults/[A-Za-z0-9-]+$", var.certificates))
    error_message = "Specify the id of a key vault: /subscriptions/…/providers/Microsoft.KeyVault/vaults/NAME."
  }
}

variable "trusted_network" {
  description = "Declares the network trusted, so that nodes may run without TLS."
  type        = bool
  default     = false
}

variable "ssh_public_key" {
  description = "SSH public key of the administrator. Azure requires one."
  type        = string
  validation {
    condition     = can(regex("^(ssh-ed25519|ssh-rsa) ", var.ssh_public_key))
    error_message = "Specify the contents of a public key file, such as id_ed25519.pub."
  }
}

variable "package_url" {
  description = "URL of the Debian package. Leave it empty if the image contains the package."
  type        = string
  default     = ""
}

variable "package_sha256" {
  description = "SHA-256 checksum of the package."
  type        = string
  default     = ""
}

variable "extra_config" {
  description = "Additional configuration keys, such as { segment_age = \"1m\" }."
  type        = map(string)
  default     = {}
}

variable "kms_key_id" {
  description = "Disk encryption set for the volumes. Defaults to a platform-managed key."
  type        = string
  default     = ""
}

variable "tags" {
  description = "Additional tags for every resource."
  type        = map(string)
  default     = {}
}

variable "package_architecture" {
  description = "Architecture of the package: amd64 or arm64. Defaults to arm64 if `package_url` contains `_arm64.deb`, to the machine's if that is empty, and otherwise to amd64."
  type        = string
  default     = ""
  validation {
    condition     = contains(["", "amd64", "arm64"], var.package_architecture)
    error_message = "Specify amd64 or arm64."
  }
}

variable "admin_cidrs" {
  description = "Public addresses from which the administrator connects. If set, a jump host admits them by SSH."
  type        = list(string)
  default     = []
  validation {
    condition     = alltrue([for cidr in var.admin_cidrs : can(cidrhost(cidr, 0)) && cidr != "0.0.0.0/0"])
    error_message = "Specify networks such as 198.51.100.7/32, not 0.0.0.0/0."
  }
}

variable "monitoring_cidrs" {
  description = "Networks that may reach port 7403, which serves only health checks and metrics. If empty, that port is off."
  type        = list(string)
  default     = []
  validation {
    condition     = alltrue([for cidr in var.monitoring_cidrs : can(cidrhost(cidr, 0)) && cidr != "0.0.0.0/0"])
    error_message = "Specify networks such as 10.0.0.0/16, not 0.0.0.0/0."
  }
}

variable "rolling_change" {
  description = "Allows machines to keep a former `machine_type` or `ssh_public_key` while you replace them one at a time."
  type        = bool
  default     = false
}

variable "kafka" {
  description = "Serves the Kafka protocol on port 9092 of the nodes and of the load balancer."
  type        = bool
  default     = false
}

variable "connect_allow" {
  description = "Hosts and networks to which SQL may connect, such as db.internal:5432."
  type        = list(string)
  default     = []
}

variable "bucket" {
  description = "Name of a storage account to create for tiered storage and backups. It must be unique in all of Azure."
  type        = string
  default     = ""
  validation {
    condition     = var.bucket == "" || can(regex("^[a-z0-9]{3,24}$", var.bucket))
    error_message = "Use 3 to 24 lower-case letters and digits."
  }
}

variable "tiered_storage" {
  description = "Keeps sealed segments in `bucket`."
  type        = bool
  default     = false
}

variable "backup_schedule" {
  description = "Times at which the first node backs up to `bucket`, as a calendar event of systemd such as daily. If empty, it never does."
  type        = string
  default     = ""
}
