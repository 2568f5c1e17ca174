# Gives each start_server block of a test file a new cluster, which servers.rs starts.
#
# Loaded before the file. The overrides `aclfile` and `user` become --aclfile. The others are set
# with CONFIG SET.

proc run_external_server_test {code overrides} {
    set acl_file ""
    if {[dict exists $overrides aclfile]} {
        set acl_file [file join [dict get $overrides dir] [dict get $overrides aclfile]]
    } elseif {[dict exists $overrides user]} {
        set acl_file [tmpfile users.acl]
        exec echo "user [dict get $overrides user]" > $acl_file
    }
    set control [socket 127.0.0.1 $::env(RAFTKV_CONTROL_PORT)]
    puts $control [file normalize $acl_file]
    flush $control
    set port [gets $control]
    close $control

    set client [redis $::host $port]
    dict for {name value} [dict remove $overrides dir aclfile user] {
        $client config set $name $value
    }
    lappend ::servers [dict create host $::host port $port config $overrides client $client]
    # The block starts on a connection that has not authenticated.
    reconnect
    uplevel 2 $code
    lpop ::servers
}

