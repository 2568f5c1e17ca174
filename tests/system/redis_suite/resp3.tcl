# Switches every connection of the suite to RESP3, and converts replies to their RESP2 shape.
#
# Loaded after the suite's own client. The reply type decides the conversion, except for two shapes
# that depend on the command: pairs, which RESP2 flattens, and per-key results, which RESP2 sends as
# pairs. A test that sends HELLO 3 sees RESP3 until it sends HELLO 2; other raw reads see RESP2.

set ::redis::pair_commands {
    HRANDFIELD ZDIFF ZINTER ZPOPMAX ZPOPMIN ZRANDMEMBER ZRANGE ZRANGEBYSCORE ZREVRANGE
    ZREVRANGEBYSCORE ZUNION
}
set ::redis::by_key_commands {XREAD XREADGROUP}

rename redis redis_in_resp2
# Arguments: server port defer tls tlsoptions readraw. A client that reads raw bytes expects RESP2.
proc redis {args} {
    set client [redis_in_resp2 {*}$args]
    if {[llength $args] < 6 || ![lindex $args 5]} {
        if {[catch {$client hello 3} error]} {
            # A connection that must authenticate first stays in RESP2.
            if {[string match NOAUTH* $error]} {return $client}
            error $error
        }
        if {[llength $args] > 2 && [lindex $args 2]} {$client read}
        set ::redis::sees_resp3($::redis::id) 0
    }
    return $client
}

# Replies come in the order of the commands.
array set ::redis::sent {}
array set ::redis::sees_resp3 {}
rename ::redis::__dispatch__raw__ ::redis::dispatch_in_resp2
proc ::redis::__dispatch__raw__ {id method argv} {
    switch [string tolower $method] {
        multi {set ::redis::queues($id) 1}
        exec - discard - reset {unset -nocomplain ::redis::queues($id)}
    }
    if {[info command ::redis::__method__$method] eq {} && !$::redis::readraw($id)} {
        lappend ::redis::sent($id) [string toupper $method]
        if {[string tolower $method] eq "hello" && [info exists ::redis::sees_resp3($id)]} {
            set ::redis::sees_resp3($id) [expr {[lindex $argv 0] == 3}]
            lset argv 0 3
        }
    }
    return [::redis::dispatch_in_resp2 $id $method $argv]
}

proc ::redis::__method__readraw {id fd val} {
    set ::redis::readraw($id) 0
    set can_change [expr {![info exists ::redis::queues($id)]}]
    if {$can_change && [info exists ::redis::sees_resp3($id)] && !$::redis::sees_resp3($id)} {
        redis_write $fd "HELLO [expr {$val ? 2 : 3}]\r\n"
        flush $fd
        read_kind $id $fd {}
    }
    set ::redis::sent($id) {}
    set ::redis::readraw($id) $val
}

rename ::redis::redis_read_reply ::redis::read_as_it_is
proc ::redis::redis_read_reply {id fd} {
    if {$::redis::readraw($id)} {
        return [redis_read_line $fd]
    }
    if {[info exists ::redis::sees_resp3($id)] && $::redis::sees_resp3($id)} {
        set ::redis::sent($id) [lrange $::redis::sent($id) 1 end]
        return [read_as_it_is $id $fd]
    }
    set name {}
    if {[info exists ::redis::sent($id)]} {
        set name [lindex $::redis::sent($id) 0]
    }
    lassign [read_kind $id $fd $name] kind value
    # A push is not the reply to a command, so it leaves the queue of sent commands alone.
    if {$kind ne ">" && $name ne {}} {
        set ::redis::sent($id) [lrange $::redis::sent($id) 1 end]
    }
    if {$kind eq "-"} {return -code error $value}
    return $value
}

# Returns the kind of a reply and its RESP2 value. An array with an error becomes that error.
proc ::redis::read_kind {id fd name} {
    set kind [redis_safe_read $fd 1]
    switch -exact -- $kind {
        _ {return [list $kind [redis_read_null $fd]]}
        # {return [list $kind [redis_read_bool $fd]]}
        = {return [list $kind [redis_read_verbatim_str $fd]]}
        $ {return [list $kind [redis_bulk_read $fd]]}
        : - ( - + - , - - {return [list $kind [redis_read_line $fd]]}
        > - ~ - * - % {return [read_parts $id $fd $name $kind]}
        | {
            set ::redis::attributes($id) [redis_read_map $id $fd]
            return [read_kind $id $fd $name]
        }
        {} {
            catch {close $fd}
            set ::redis::fd($id) {}
            return -code error "I/O error reading reply"
        }
        default {return -code error "Bad protocol, '$kind' as reply type byte"}
    }
}

proc ::redis::read_parts {id fd name kind} {
    set count [redis_read_line $fd]
    set width [expr {$kind eq "%" ? 2 : 1}]
    set error {}
    set parts {}
    for {set i 0} {$i < $count} {incr i} {
        set part {}
        for {set j 0} {$j < $width} {incr j} {
            lassign [read_kind $id $fd {}] within value
            if {$within eq "-" && $error eq {}} {set error $value}
            lappend part $value
        }
        if {$kind eq "%" && $name in $::redis::by_key_commands} {
            lappend parts $part
        } elseif {$kind eq "%"} {
            lappend parts {*}$part
        } elseif {$within eq "*" && $name in $::redis::pair_commands} {
            lappend parts {*}$value
        } else {
            lappend parts $value
        }
    }
    if {$error ne {}} {return [list - $error]}
    return [list $kind $parts]
}
