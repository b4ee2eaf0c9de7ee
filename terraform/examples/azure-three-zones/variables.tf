variable "region" {
  description = "Region with at least three zones."
  type        = string
  default     = "westeurope"
}

variable "node_count" {
  description = "Number of nodes."
  type        = number
  default     = 3
}

variable "package_url" {
  description = "URL of the Debian package."
  type        = string
}

variable "package_sha256" {
  description = "SHA-256 checksum of the package."
  type        = string
}

variable "ssh_public_key" {
  description = "SSH public key of the administrator."
  type        = string
}

variable "certificates" {
  description = "Location of the certificates; see the module's input of the same name. If empty, nodes run without TLS and the network must be trusted."
  type        = string
  default     = ""
}

variable "admin_cidrs" {
  description = "Your public addresses, such as 198.51.100.7/32, which a jump host admits by SSH. Leave it empty if you have another route into the network."
  type        = list(string)
  default     = []
}

variable "client_cidrs" {
  description = "Linked networks that clients may connect from."
  type        = list(string)
  default     = []
}

variable "machine_type" {
  description = "Instance type of the machines."
  type        = string
  default     = "Standard_D4s_v5"
}

variable "package_architecture" {
  description = "Architecture of the package, if its URL does not say."
  type        = string
  default     = ""
}

variable "volume_gb" {
  description = "Size of each data volume, in GB."
  type        = number
  default     = 100
}

variable "rolling_change" {
  description = "Set while you replace the machines one at a time."
  type        = bool
  default     = false
}

variable "bucket" {
  description = "Name of the store to create for tiered storage and backups."
  type        = string
  default     = ""
}

variable "tiered_storage" {
  description = "Keeps sealed segments in the bucket."
  type        = bool
  default     = false
}

variable "backup_schedule" {
  description = "Times of backups to the bucket, such as daily."
  type        = string
  default     = ""
}

variable "connect_allow" {
  description = "Hosts and networks to which SQL may connect, such as db.internal:5432."
  type        = list(string)
  default     = []
}

variable "kafka" {
  description = "Serves the Kafka protocol on port 9092."
  type        = bool
  default     = false
}

variable "extra_config" {
  description = "Additional configuration keys, such as { transaction_timeout = \"1m\" }."
  type        = map(string)
  default     = {}
}
