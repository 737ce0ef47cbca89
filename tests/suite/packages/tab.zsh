# Types a command with tabs into an interactive shell, and prints the command's output.
# Arguments: shell, binary, data directory. The working directory is empty.
set -e
export HOME=$PWD PATH=$PWD:$PATH TERM=dumb
unset XDG_CONFIG_HOME XDG_DATA_HOME
ln -s $2 driftless
ln -s $3 hub
driftless completion $1 >_driftless
zmodload zsh/zpty
case $1 in
    bash) zpty -b shell bash --norc; zpty -w shell 'source ./_driftless' ;;
    zsh) zpty -b shell zsh -f; zpty -w shell 'fpath=(~ $fpath); autoload compinit; compinit -u' ;;
    fish) zpty -b shell fish --no-config; zpty -w shell 'source ./_driftless' ;;
esac
zpty -w shell $'driftless ge\t--no-head\t--data-dir ~/hub site/st\t-o name >output; touch ended'
until [[ -e ended ]] || (( SECONDS > 60 )); do
    zpty -r shell >&2 || sleep 0.1
done
zpty -d shell
[[ -s output ]] && cat output
