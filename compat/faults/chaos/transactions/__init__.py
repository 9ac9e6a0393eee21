"""The history of the transactional and the compacted topic, its rules, and a planted fault for every rule."""
