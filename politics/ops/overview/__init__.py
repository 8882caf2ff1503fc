"""What the command line and the dashboard show of groups and services, and the orders that operators give there."""
