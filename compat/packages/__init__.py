"""What a user installs and reads works: release files, manifests, the quickstart and the manual."""
