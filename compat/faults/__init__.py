"""The broker keeps its promises under kills, splits, full disks and mistakes."""
