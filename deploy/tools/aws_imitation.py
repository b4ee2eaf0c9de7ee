"""moto's server, with its arguments, mended in one point: when a machine is terminated, AWS lets go of
the network interfaces that outlive it. moto keeps them attached, so that they could never be deleted.
"""

from moto import server
from moto.ec2.models.instances import Instance

terminate = Instance.terminate


def terminate_and_detach(machine):
    state = terminate(machine)
    for interface in machine.nics.values():
        interface.instance = interface.attachment_id = None
        interface.status = "available"
    return state


Instance.terminate = terminate_and_detach
server.main()
