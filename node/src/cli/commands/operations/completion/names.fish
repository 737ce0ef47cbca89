
function __fish_driftless_find_names
    set -l words (commandline -opc)
    set -l current (commandline -ct)
    command -q $words[1]; or return
    set -g __fish_driftless_names (command $words[1] __complete $words[2..] "$current" 2>/dev/null </dev/null)
    set -q __fish_driftless_names[1]
end
complete -c driftless -f -n __fish_driftless_find_names -a '$__fish_driftless_names'
for option in namespace site
    complete -c driftless -x -l $option -n __fish_driftless_find_names -a '$__fish_driftless_names'
end
complete -c driftless -x -s n -n __fish_driftless_find_names -a '$__fish_driftless_names'
