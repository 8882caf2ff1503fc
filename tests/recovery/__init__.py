"""Every long-running part works again after a fault, alone, with no standby that could hide it."""
