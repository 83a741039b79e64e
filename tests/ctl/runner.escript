#!/usr/bin/env escript
%%! -hidden +S 1:1 +sbwt none +sbwtdcpu none +sbwtdio none
%% Runs many commands of one RabbitMQ CLI tool in one VM, whose start costs more than a command.
%% The tools select their verbs by the script's name, so record.py installs a copy under each name.
%% Reads a JSON array of arguments per line, and answers with the exit code and standard output.
-mode(compile).

main([Libraries]) ->
    ok = io:setopts([binary, {encoding, utf8}]),
    code:add_pathsa(filelib:wildcard(Libraries ++ "/*/ebin")),
    {ok, _} = application:ensure_all_started(elixir),
    keep_running(),
    serve(escript:script_name() ++ ".out").

%% The tools pass their work to Elixir's `Kernel.CLI.run`, which halts the VM afterwards. This
%% replacement lets the exit code end the calling process instead.
keep_running() ->
    Form = fun(Text) ->
        {ok, Tokens, _} = erl_scan:string(Text),
        {ok, Parsed} = erl_parse:parse_form(Tokens),
        Parsed
    end,
    Source = ["-module('Elixir.Kernel.CLI').", "run(Work) -> Work([]).", "run(Work, _) -> Work([])."],
    {ok, Module, Code} = compile:forms(lists:map(Form, Source), [export_all]),
    {module, Module} = code:load_binary(Module, "", Code).

serve(File) ->
    case io:get_line("") of
        eof -> ok;
        Line ->
            io:put_chars([json:encode(answer(json:decode(Line), File)), $\n]),
            serve(File)
    end.

%% `null` asks for the tool's verbs, including those that its help hides.
answer(null, _) ->
    maps:keys('Elixir.RabbitMQ.CLI.Core.CommandModules':load(#{}));
answer(Arguments, File) ->
    {ok, Output} = file:open(File, [write, {encoding, utf8}]),
    {_, Monitor} = spawn_monitor(fun() ->
        group_leader(Output, self()),
        'Elixir.RabbitMQCtl':main([unicode:characters_to_list(Word) || Word <- Arguments])
    end),
    Code = receive {'DOWN', Monitor, _, _, Reason} -> exit_code(Reason) end,
    ok = file:close(Output),
    {ok, Text} = file:read_file(File),
    [Code, Text].

exit_code({shutdown, Code}) -> Code;
exit_code(normal) -> 0;
exit_code(Crash) -> error(Crash).
