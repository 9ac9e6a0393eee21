module walser/compat/mqtt/load

go 1.27.0
