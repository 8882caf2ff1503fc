"""What the command line uses to observe and operate a fleet. Start at `overview`."""
