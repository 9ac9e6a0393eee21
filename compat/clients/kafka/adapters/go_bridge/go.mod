module walser/compat/bridge

go 1.27.0
