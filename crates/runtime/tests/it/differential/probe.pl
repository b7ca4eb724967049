# Prints what a container's process is and sees, one fact to a line. PROBE_PATHS has the paths to describe, and
# PROBE_CALLS the system calls to try, each as its number and its first argument.
$| = 1;
sub slurp { open(my $file, '<', $_[0]) or return "error: $!"; local $/; return scalar <$file> }
sub names { opendir(my $dir, $_[0]) or return "error: $!"; return sort grep { !/^\.\.?$/ } readdir $dir }
sub describe { my @s = stat $_[0] or return "error: $!"; sprintf '%o %d:%d device %d', @s[2, 4, 5, 6] }

my $status = slurp('/proc/self/status');
print "$_\n" for $status =~ /^((?:Uid|Gid|Umask|Cap\w+|NoNewPrivs|Seccomp|SigBlk|SigIgn):.*)/mg;
my %groups = map { $_ => 1 } split ' ', ($status =~ /^Groups:(.*)/m)[0];
print "groups @{[sort keys %groups]}\n";
print "limit $_\n" for split /\n/, slurp('/proc/self/limits');
print 'OOM score ', slurp('/proc/self/oom_score_adj');
print 'hostname ', slurp('/proc/sys/kernel/hostname');
print 'is first ', $$ == 1 ? 1 : 0, "\n";
print "arguments @ARGV\n";
print "variable @{[s/\n/\\n/gr]}\n" for split /\0/, slurp('/proc/self/environ');
print 'directory ', readlink('/proc/self/cwd'), ' ', describe('.'), "\n";
print "descriptors @{[names('/proc/self/fd')]}\n";
printf "stream %d type %o device %d\n", $_, (stat "/proc/self/fd/$_")[2] >> 12, (stat _)[6] for 0 .. 2;

for (split /\n/, slurp('/proc/self/mountinfo')) {
    my ($target, $options, $propagation, $type) = /^(?:\S+ ){4}(\S+) (\S+) (.*?)- (\S+)/;
    print "mount $target $type $options ", $propagation =~ s/:\d+//gr, "\n";
}
print "entry /dev/$_ ", readlink("/dev/$_") // describe("/dev/$_"), "\n" for names('/dev');
for (qw(tun unassigned)) {
    print "device $_ ", open(my $device, '<', "/probe/$_") ? 'opens' : $!, "\n";
}
for (split /:/, $ENV{PROBE_PATHS}) {
    print "path $_ ", describe($_), " @{[-d $_ ? names($_) : slurp($_) =~ s/\n/\\n/gr]}\n";
}
for (split ' ', $ENV{PROBE_CALLS}) {
    my ($number, $argument) = map { 0 + $_ } split /,/;
    print "call $_ ", syscall($number, $argument, -1, -1, -1, -1) == -1 ? $! : 'succeeds', "\n";
}
print "end\n";
sleep 3600 unless $ARGV[0] eq 'exec';
