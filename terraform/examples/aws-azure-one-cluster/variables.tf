variable "aws_region" {
  description = "AWS region with at least three zones."
  type        = string
  default     = "eu-west-1"
}

variable "image_id" {
  description = "Machine image. Defaults to the newest Debian 12."
  type        = string
  default     = ""
}

variable "package_url" {
  description = "URL of the Debian package."
  type        = string
}

variable "package_sha256" {
  description = "SHA-256 checksum of the package."
  type        = string
}

variable "azure_region" {
  description = "Azure region with at least two zones."
  type        = string
  default     = "westeurope"
}

variable "ssh_public_key" {
  description = "SSH public key of the administrator."
  type        = string
}

variable "admin_cidrs" {
  description = "Your public addresses, such as 198.51.100.7/32, which a jump host admits by SSH. Leave it empty if you have another route into the network."
  type        = list(string)
  default     = []
}

variable "rolling_change" {
  description = "Set while you replace the machines one at a time."
  type        = bool
  default     = false
}

variable "extra_config" {
  description = "Additional configuration keys, such as { transaction_timeout = \"1m\" }."
  type        = map(string)
  default     = {}
}
