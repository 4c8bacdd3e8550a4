module highwater.invalid/driver

go 1.19

require highwater.invalid/highwater v0.0.0

replace highwater.invalid/highwater => ../../../../clients/go
