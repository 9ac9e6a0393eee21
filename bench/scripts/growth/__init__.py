"""The benchmark of growth: what each operation costs at a usual size, and at a larger one."""
