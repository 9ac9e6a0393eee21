"""The broker keeps its promises under kills, splits, full disks, upgrades and mistakes."""
